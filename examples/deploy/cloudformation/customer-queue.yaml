# A customer applies this in their own account. See docs/aws.md.
AWSTemplateFormatVersion: "2010-09-09"
Description: A queue for webhooks, its dead-letter queue, and a role with which the sender delivers to it.

Parameters:
  SenderArn:
    Type: String
    Description: The IAM principal of the service that sends the webhooks.
    AllowedPattern: 'arn:aws[a-z-]*:iam::\d{12}:(root|(role|user)/[\w+=,.@/-]+)'
  ExternalId:
    Type: String
    Description: The external id that the sender assigned to you.
    AllowedPattern: '[\w+=,.@:/-]+'
    MinLength: 2
    MaxLength: 1224
  QueueType:
    Type: String
    Description: A FIFO queue keeps the order within each message group. A change replaces both queues.
    AllowedValues: [standard, fifo]
    Default: standard
  VisibilityTimeout:
    Type: Number
    Description: Seconds until a message that was not deleted is delivered again. For Lambda, at least six times the function's timeout.
    MinValue: 1
    MaxValue: 43200
    Default: 180

Conditions:
  IsFifo: !Equals [!Ref QueueType, fifo]

Resources:
  DeadLetterQueue:
    Type: AWS::SQS::Queue
    # Deleting the stack revokes the sender's access, and keeps unread messages.
    # Both queues remain, so a new stack needs another name.
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      QueueName: !If [IsFifo, !Sub "${AWS::StackName}-dead.fifo", !Sub "${AWS::StackName}-dead"]
      FifoQueue: !If [IsFifo, true, !Ref "AWS::NoValue"]
      MessageRetentionPeriod: 1209600 # 14 days
      SqsManagedSseEnabled: true

  Queue:
    Type: AWS::SQS::Queue
    DeletionPolicy: RetainExceptOnCreate
    UpdateReplacePolicy: Retain
    Properties:
      QueueName: !If [IsFifo, !Sub "${AWS::StackName}.fifo", !Ref "AWS::StackName"]
      FifoQueue: !If [IsFifo, true, !Ref "AWS::NoValue"]
      MaximumMessageSize: 1048576
      # Less than the dead-letter queue's, because a standard message keeps its age there.
      MessageRetentionPeriod: 345600 # 4 days
      SqsManagedSseEnabled: true
      VisibilityTimeout: !Ref VisibilityTimeout
      RedrivePolicy:
        deadLetterTargetArn: !GetAtt DeadLetterQueue.Arn
        maxReceiveCount: 5

  SenderRole:
    Type: AWS::IAM::Role
    Properties:
      # The sender's own policy allows only roles with this path.
      Path: /webhook-delivery/
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal:
              AWS: !Ref SenderArn
            Action: sts:AssumeRole
            Condition:
              StringEquals:
                sts:ExternalId: !Ref ExternalId
          # EKS Pod Identity passes session tags, and IAM Roles Anywhere a source identity.
          # These actions alone do not allow assuming the role.
          - Effect: Allow
            Principal:
              AWS: !Ref SenderArn
            Action: ["sts:TagSession", "sts:SetSourceIdentity"]
      Policies:
        - PolicyName: send
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["sqs:SendMessage", "sqs:GetQueueAttributes"]
                Resource: !GetAtt Queue.Arn

Outputs:
  QueueUrl:
    Description: Give this to the sender.
    Value: !Ref Queue
  RoleArn:
    Description: Give this to the sender.
    Value: !GetAtt SenderRole.Arn
  QueueArn:
    Description: For your consumer's policy, or a Lambda trigger.
    Value: !GetAtt Queue.Arn
  DeadLetterQueueArn:
    Description: Holds the messages that your consumer failed five times.
    Value: !GetAtt DeadLetterQueue.Arn
